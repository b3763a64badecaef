"""What connects to other packages, such as Django Ninja and Stripe's SDK. It needs the extra ``test-thorough``."""
