"""A django-tenants project. Its tests choose the database and the recipe in the environment."""

import os

from tests import services

APP = "tests.contrib.django_tenants.customers"
NAME, RECIPE = os.environ["TENANTS_DATABASE"], os.environ["TENANTS_RECIPE"]

ALLOWED_HOSTS = ["*"]
_database = {"ENGINE": "django_tenants.postgresql_backend", "NAME": NAME}
DATABASES = {"default": services.SERVICES["postgres"].settings() | _database}
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
if router := os.environ.get("TENANTS_ROUTER"):
    DATABASE_ROUTERS.insert(0, router)
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
SHARED_APPS = ["django_tenants", APP, "django.contrib.contenttypes", "vtrr_django"]
TENANT_APPS = ["django.contrib.sessions"]
INSTALLED_APPS = SHARED_APPS + TENANT_APPS
if "TENANTS_BEAT" in os.environ:
    for _apps in (SHARED_APPS, TENANT_APPS, INSTALLED_APPS):
        _apps.append("django_celery_beat")
MIDDLEWARE = ["django_tenants.middleware.main.TenantMainMiddleware"]
ROOT_URLCONF = f"{APP}.urls"
SECRET_KEY = "not a secret"
SILENCED_SYSTEM_CHECKS = ["vtrr.W005"]  # Only the scenarios load the Celery app.
TASKS = {
    "default": {
        "BACKEND": "vtrr_django.backend.FairBackend",
        "QUEUES": ["default", "short", "triggered"],
    }
}
TENANT_DOMAIN_MODEL = "customers.Domain"
TENANT_MODEL = "customers.Client"
VTRR = {
    "QUEUES": {
        "default": {"RETRY": None},
        "short": {"SOFT_TIME_LIMIT": 0.3, "RETRY": None},
        "triggered": {"CELERY_QUEUE": "triggers", "RETRY": None},
        "held": {},
    }
}
if RECIPE:
    MIDDLEWARE += ["vtrr_django.middleware.tenant_middleware"]
    VTRR |= {"TENANT_SCOPE": f"{RECIPE}.tenant_scope", "REQUEST_TENANT": f"{RECIPE}.request_tenant"}
