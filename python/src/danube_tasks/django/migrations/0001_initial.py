import uuid

from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState
from django.utils import timezone

from danube_tasks.outbox._table import STATEMENTS


class CreateOutbox(migrations.CreateModel):
    """On PostgreSQL, runs what `danube-tasks outbox schema` prints. SQLite gets Django's table with the same indexes."""

    def database_forwards(
        self, app_label: str, schema_editor: BaseDatabaseSchemaEditor, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        connection = schema_editor.connection
        if not self.allow_migrate_model(connection.alias, to_state.apps.get_model(app_label, self.name)):
            return
        create_table, *create_indexes = STATEMENTS
        if connection.vendor == "postgresql":
            schema_editor.execute(create_table, None)
        else:
            super().database_forwards(app_label, schema_editor, from_state, to_state)
        if connection.vendor in ("postgresql", "sqlite"):
            for statement in create_indexes:
                schema_editor.execute(statement, None)


class Migration(migrations.Migration):
    initial = True

    operations = [
        CreateOutbox(
            name="OutboxRow",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("ticket", models.UUIDField(default=uuid.uuid4)),
                ("topic", models.TextField()),
                ("key", models.TextField(null=True)),
                ("attributes", models.JSONField(default=dict)),
                ("payload", models.BinaryField(default=b"")),
                ("schema_subject", models.TextField(null=True)),
                ("track", models.BooleanField(default=False)),
                ("created_at", models.DateTimeField(default=timezone.now)),
                ("producer", models.TextField(null=True)),
                ("sequence", models.BigIntegerField(null=True)),
                ("principal", models.TextField(null=True)),
                ("claimed_until", models.DateTimeField(null=True)),
                ("taken_over", models.BooleanField(null=True)),
                ("schema_id", models.BigIntegerField(null=True)),
                ("schema_version", models.BigIntegerField(null=True)),
                ("task", models.TextField(null=True)),
                ("kept_until", models.DateTimeField(null=True)),
                ("error", models.TextField(null=True)),
            ],
            options={"db_table": "danube_outbox", "default_permissions": ()},
        ),
    ]
