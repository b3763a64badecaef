"""djoser, dj-rest-auth, allauth, OAuth Toolkit and Python Social Auth under ``protect()``."""

import json
import subprocess
import sys


def test_logins_and_token_views_are_excluded_and_the_other_views_of_their_packages_are_protected():
    command = [sys.executable, "-m", "tests.packages.extras.others.login_site"]
    site = subprocess.run(command, capture_output=True, check=False, text=True)
    assert site.returncode == 0, site.stderr
    found = json.loads(site.stdout)
    assert "auth_token" in found["login"]
    assert found["records"] == 0
    assert found["protected"] == [
        "/allauth.urls/sessions/",
        "/dj_rest_auth.urls/user/",
        "/djoser.urls/users/",
        "/djoser.urls/users/<id>/",
        "/djoser.urls/users/me/",
        "/djoser.urls/users/set_username/",
        "/orders/",
    ]
