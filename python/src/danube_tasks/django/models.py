"""The outbox as a model, so that routers, `flush` and test databases know it. docs/formats/outbox.md describes the columns."""

import uuid

from django.db import models
from django.utils import timezone

from ..outbox._table import TABLE


class OutboxRow(models.Model):
    id = models.BigAutoField(primary_key=True)
    ticket = models.UUIDField(default=uuid.uuid4)
    topic = models.TextField()
    key = models.TextField(null=True)
    attributes = models.JSONField(default=dict)
    payload = models.BinaryField(default=b"")
    schema_subject = models.TextField(null=True)
    track = models.BooleanField(default=False)
    created_at = models.DateTimeField(default=timezone.now)
    producer = models.TextField(null=True)
    sequence = models.BigIntegerField(null=True)
    principal = models.TextField(null=True)
    claimed_until = models.DateTimeField(null=True)
    taken_over = models.BooleanField(null=True)
    schema_id = models.BigIntegerField(null=True)
    schema_version = models.BigIntegerField(null=True)
    task = models.TextField(null=True)
    kept_until = models.DateTimeField(null=True)
    error = models.TextField(null=True)

    class Meta:
        db_table = TABLE
        default_permissions = ()
