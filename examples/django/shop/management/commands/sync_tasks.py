from django.core.management import BaseCommand
from shop.tasks import tasks


class Command(BaseCommand):
    help = "Register the schedules with Horae. Run it on each deploy, after migrate."

    def handle(self, *args, **options):
        tasks.sync()
