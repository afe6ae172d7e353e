"""Resumable jobs with the real Wagtail and django-money."""

import json

import pytest

from tests import services
from tests.management.shop import Project
from tests.settings import SQLITE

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
TASKS = """
from djmoney.money import Money
from wagtail.models import Page
from shop.models import Article, Banner, Product
from vtrr_django import get_queue

task = get_queue().task(store_result=True)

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
def edit_page(self):
    page = Article.objects.order_by("pk").first()
    for heading in self.iterate("headings", "xyz"):
        str(page.body)
        if heading == "z" and not self.request.retries:
            self.retry(countdown=0)
        page.body.append(("heading", heading))
        page.save()
    return [one.value for one in page.body.blocks_by_name("heading")]

@task
def raise_price(self, saves):
    product = Product.objects.order_by("pk").first()
    for amount in self.iterate("amounts", [1, 2, 3]):
        if amount == 3 and not self.request.retries:
            self.retry(countdown=0)
        product.price += Money(amount, "EUR")
        if saves:
            product.save()
    return int(product.price.amount)
"""
APPS = [
    *("django.contrib.auth", "django.contrib.contenttypes", "taggit", "djmoney"),
    *("wagtail", "wagtail.search", "wagtail.snippets", "vtrr_django", "shop"),
]


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """A function that runs a task under ``vtrr_worker``, and returns its result and error."""
    services.need_installed("wagtail")
    services.need_installed("djmoney")
    folder = tmp_path_factory.mktemp("libraries")
    project = Project(
        folder,
        {"models": MODELS, "tasks": TASKS, "urls": "urlpatterns = []"},
        DATABASES={"default": SQLITE | {"NAME": "db.sqlite3"}},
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

    def run(task, *args):
        job_id = evaluate(f"{task}.enqueue(*{args}, partition_key='acme')")
        project.manage("vtrr_worker", "--burst")
        return evaluate(f"[(job := get_queue().find({job_id!r})).result, job.reason]")

    project.manage("makemigrations", "shop")
    project.manage("migrate")
    evaluate("create()")
    return run


def test_a_loop_can_read_and_save_a_stream_field(run):
    assert run("edit_page") == [["old", "x", "y", "z"], ""]


def test_a_price_must_be_saved_in_each_item(run):
    assert "changes 'product.price'" in run("raise_price", False)[1]
    assert run("raise_price", True) == [106, ""]
