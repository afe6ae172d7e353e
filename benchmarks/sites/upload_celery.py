"""An upload view with plain Celery. See ``benchmarks.upload``."""

from __future__ import annotations

from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path

from benchmarks.sites.upload import Upload, app, create_table, post

__all__ = ["create_table", "post"]


@app.task
def process_file(upload_id: int, number: int) -> None:
    """Do nothing with a file."""


@transaction.atomic
def view(request: HttpRequest) -> JsonResponse:
    upload = Upload.objects.create(tenant=request.POST["tenant"], files=int(request.POST["files"]))
    for number in range(upload.files):
        process_file.delay_on_commit(upload.pk, number)
    return JsonResponse({"id": upload.pk}, status=201)


urlpatterns = [path("upload/", view)]
