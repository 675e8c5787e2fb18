"""The app's configuration."""

from django.apps import AppConfig


class HoraeConfig(AppConfig):
    name = "horae_sdk.django"
    label = "horae"
