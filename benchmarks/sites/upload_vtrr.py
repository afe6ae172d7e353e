"""An upload view with a Redis queue that Celery runs. See ``benchmarks.upload``."""

from __future__ import annotations

from typing import Any

from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path

from benchmarks.sites.upload import Upload, create_table, post
from vtrr_django import get_queue

__all__ = ["create_table", "post"]

queue = get_queue("default")


@queue.task
def process_file(self: Any, upload_id: int, number: int) -> None:
    """Do nothing with a file."""


@transaction.atomic
def view(request: HttpRequest) -> JsonResponse:
    upload = Upload.objects.create(tenant=request.POST["tenant"], files=int(request.POST["files"]))
    jobs = [{"args": [upload.pk, number]} for number in range(upload.files)]
    process_file.queue(upload.tenant, jobs)
    return JsonResponse({"id": upload.pk}, status=201)


urlpatterns = [path("upload/", view)]
