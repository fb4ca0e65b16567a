"""Django's admin as its tutorial leaves it, and a browser for it."""

import re
import shutil
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request
from http.cookiejar import CookieJar
from pathlib import Path

from tests.e2e.harness import Answer
from tests.services.harness import APPS

ADMIN = {"username": "admin", "password": "correct horse"}


class Browser:
    """Keeps cookies, follows redirects, and sends the hidden token of the page that it saw last."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.opener = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(CookieJar()))
        self.token = ""

    def open(self, path: str, form: dict[str, str] | None = None) -> Answer:
        """Get a page, or post a form and get the page it leads to."""
        data = None if form is None else urllib.parse.urlencode({**form, "csrfmiddlewaretoken": self.token}).encode()
        try:
            response = self.opener.open(self.url + path, data, timeout=60)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            answer = Answer(response.status, {k.lower(): v for k, v in response.headers.items()}, response.read())
        found = re.search(rb'name="csrfmiddlewaretoken" value="(\w+)"', answer.body)
        self.token = found[1].decode() if found else ""
        return answer


def tutorial(project: Path) -> None:
    """Go through the tutorial in a new directory, up to the admin of part 7."""

    def run(*command: str, **environment: str) -> None:
        subprocess.run([sys.executable, *command], cwd=project, check=True, env=environment, capture_output=True)

    run("-m", "django", "startproject", "mysite", ".")
    run("manage.py", "startapp", "polls")
    for name in ("models.py", "admin.py"):
        shutil.copy(APPS / "polls" / name, project / "polls")
    settings = project / "mysite" / "settings.py"
    settings.write_text(
        settings.read_text().replace("INSTALLED_APPS = [", 'INSTALLED_APPS = [\n    "polls.apps.PollsConfig",')
    )
    run("manage.py", "makemigrations", "polls")
    run("manage.py", "migrate")
    account = {"DJANGO_SUPERUSER_PASSWORD": ADMIN["password"]}
    run("manage.py", "createsuperuser", "--noinput", "--username", "admin", "--email", "a@example.org", **account)


def question(text: str) -> dict[str, str]:
    """Return the form as it is sent with no choices filled in."""
    choices = {"choice_set-TOTAL_FORMS": "0", "choice_set-INITIAL_FORMS": "0"}
    return {"question_text": text, "pub_date_0": "2026-11-21", "pub_date_1": "12:00:00", **choices}
