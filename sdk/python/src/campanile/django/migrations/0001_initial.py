"""Creates the outbox's table."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    operations = (
        migrations.CreateModel(
            name="OutboxRow",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("app", models.TextField()),
                ("job_key", models.TextField()),
                ("job", models.TextField()),
                ("ordered_key", models.TextField(null=True)),
                ("traceparent", models.TextField(null=True)),
                ("error", models.TextField(null=True)),
                ("retry_at", models.BigIntegerField(null=True)),
            ],
            options={"db_table": "campanile_outbox"},
        ),
    )
