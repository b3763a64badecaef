"""A fork of the app ``checkout`` of django-oscar, which places a hold on the card and captures it in a task."""
