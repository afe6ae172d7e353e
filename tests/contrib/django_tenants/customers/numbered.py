"""The manual's recipe, but with primary keys as the tenants' keys."""

from django_tenants.utils import get_tenant_model, tenant_context


def tenant_scope(key):
    return tenant_context(get_tenant_model().objects.get(pk=key))


def request_tenant(request):
    return request.tenant.pk
