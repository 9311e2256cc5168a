"""A Django service in one file, whose view sends a record. docs/python/blocking.md explains it."""

import os

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, JsonResponse
from django.urls import path

from duolog import BlockingProducer

TOPIC = os.environ.get("ORDERS_TOPIC", "orders")
producer = BlockingProducer()


def order(request: HttpRequest) -> JsonResponse:
    producer.send_and_wait(TOPIC, request.body, timeout=10)
    return JsonResponse({"accepted": True}, status=202)


urlpatterns = [path("orders", order)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1", "localhost"])
application = get_wsgi_application()
