"""Create the outbox."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.CreateModel(
            name="OutboxEntry",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("application", models.CharField(max_length=64)),
                ("job_name", models.CharField(db_index=True, max_length=200)),
                ("write", models.TextField()),
                ("created_s", models.FloatField()),
                ("claim", models.CharField(default="", max_length=32)),
                ("claimed_until_s", models.FloatField(default=0)),
            ],
            options={"db_table": "horae_outbox", "default_permissions": ()},
        ),
    )
