"""The project's settings. The test sets PROJECT_FOLDER."""

import logging
import os
import sys

INSTALLED_APPS = ["horae_sdk.django", "tests.support.django_project"]
HORAE = {"name": "project", "deadline_s": 3}
_BACKEND = {"BACKEND": "horae_sdk.django.backend.HoraeBackend", "QUEUES": ["default", "mail"]}
TASKS = {"default": _BACKEND, "retrying": {**_BACKEND, "OPTIONS": {"max_retries": 1, "backoff_base_s": 0.1}}}
DATABASES = {
    alias: {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": f"{os.environ['PROJECT_FOLDER']}/{alias}",
        "CONN_MAX_AGE": age,
    }
    for alias, age in (("default", 0), ("persistent", None))
}
TIME_ZONE = "UTC"
LOGGING_CONFIG = None
logging.getLogger("django.tasks").setLevel(logging.INFO)
logging.getLogger("django.tasks").addHandler(logging.StreamHandler(sys.__stderr__))
