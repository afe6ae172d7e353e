"""Recorded rows with the real Wagtail and django-money."""

import json

import pytest

from tests import services
from tests.management.shop import Project

pytestmark = [pytest.mark.documents, pytest.mark.extended]

MODELS = """
from django.db import models
from djmoney.models.fields import MoneyField
from wagtail import blocks
from wagtail.fields import StreamField
from wagtail.models import Page
from wagtail.snippets.blocks import SnippetChooserBlock

class Banner(models.Model):
    text = models.TextField()

class Event(blocks.StructBlock):
    day = blocks.DateBlock()
    speakers = blocks.ListBlock(blocks.CharBlock())
    notes = blocks.RichTextBlock(required=False)

class Article(Page):
    body = StreamField([
        ("heading", blocks.CharBlock()),
        ("link", blocks.PageChooserBlock("shop.Article")),
        ("banner", SnippetChooserBlock(Banner)),
        ("event", Event()),
    ])

class Product(models.Model):
    price = MoneyField(max_digits=9, decimal_places=2, default_currency="EUR")
    is_listed = models.BooleanField(default=False)
"""
SERVICES = """
def save_all(job, rows, **values):
    for row in job.iterate("rows", rows):
        vars(row).update(values)
        row.save()
"""
TASKS = """
from django.db import connection
from django.test.utils import CaptureQueriesContext
from djmoney.money import Money
from wagtail.models import Page
from shop.models import Article, Banner, Product
from shop.services import save_all
from vtrr_django import get_queue

task = get_queue().task(store_result=True, max_retries=0)

def body(heading):
    event = {"day": "2030-01-02", "speakers": ["Ann"]}
    parts = {"heading": heading, "event": event, "banner": Banner.objects.get().pk}
    return [{"type": name, "value": value} for name, value in parts.items()]

def create():
    Banner.objects.create(text="Sale")
    root = Page.get_first_root_node()
    pages = [root.add_child(instance=Article(title=title, body=body("old"))) for title in "abcde"]
    for page, other in (pages[:2], pages[1::-1]):
        page.body.append(("link", other))
        page.save()
    Product.objects.bulk_create(Product(price=Money(100, "EUR")) for _ in range(3))

@task
def list_titles(self):
    with CaptureQueriesContext(connection) as queries:
        return ["".join(page.title for page in Article.objects.all()), len(queries)]

@task
def edit_pages(self):
    untouched, rendered, assigned, nested, appended = rows = Article.objects.order_by("pk")
    str(rendered.body)
    assigned.body[0].value = "assigned"
    nested.body[1].value["speakers"].append("Bob")
    appended.body.append(("heading", "appended"))
    self.step("edit", lambda: Article.objects.update(body=body("new")))
    save_all(self, rows, seo_title="saved")
    return [texts_of(page.body) for page in rows.all()]

def texts_of(body):
    return [*(one.value for one in body.blocks_by_name("heading")), *body[1].value["speakers"]]

@task
def raise_prices(self):
    rows = Product.objects.order_by("pk")
    str(sum(row.price for row in rows))
    rows[2].price += Money(1, "EUR")
    self.step("raise", lambda: Product.objects.update(price=Money(120, "EUR")))
    save_all(self, rows, is_listed=True)
    return [[int(row.price.amount), row.is_listed] for row in rows.all()]
"""
APPS = [
    *("django.contrib.auth", "django.contrib.contenttypes", "taggit", "djmoney"),
    *("wagtail", "wagtail.search", "wagtail.snippets", "vtrr_django", "shop"),
]


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """A function that runs a task under ``vtrr_worker``, and returns its result."""
    services.need_installed("wagtail")
    services.need_installed("djmoney")
    folder = tmp_path_factory.mktemp("libraries")
    project = Project(
        folder,
        {"models": MODELS, "services": SERVICES, "tasks": TASKS, "urls": "urlpatterns = []"},
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}},
        INSTALLED_APPS=APPS,
        ROOT_URLCONF="shop.urls",
        STATIC_URL="/static/",
        TEMPLATES=[
            {"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}
        ],
    )

    def evaluate(code):
        script = f"import json; from shop.tasks import *; print(json.dumps({code}))"
        return json.loads(project.manage("shell", "-v0", "-c", script).splitlines()[0])

    def run(task):
        job_id = evaluate(f"{task}.enqueue(partition_key='acme')")
        output = project.manage("vtrr_worker", "--burst")
        assert "Traceback" not in output, output
        return evaluate(f"get_queue().find({job_id!r}).result")

    project.manage("makemigrations", "shop")
    project.manage("migrate")
    evaluate("create()")
    return run


def test_a_job_without_a_loop_lists_linked_pages_with_one_query(run):
    assert run("list_titles") == ["abcde", 1]


def test_a_loop_only_keeps_the_stream_fields_that_the_job_has_changed(run):
    assert run("edit_pages") == [
        ["new", "Ann"],
        ["new", "Ann"],
        ["assigned", "Ann"],
        ["old", "Ann", "Bob"],
        ["old", "appended", "Ann"],
    ]


def test_reading_a_price_does_not_undo_a_step(run):
    assert run("raise_prices") == [[120, True], [120, True], [101, True]]
