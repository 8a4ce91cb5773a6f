import io
import logging

from django.http import JsonResponse
from django.urls import path

from . import scenarios, tasks


@tasks.task
def beside_views():
    return "found"


def play(request, name):
    """Answers with what a scenario returns, and what the SDK has logged meanwhile."""
    handler = logging.StreamHandler(io.StringIO())
    logging.getLogger("campanile").handlers = [handler]
    value = getattr(scenarios, name)(**request.GET.dict())
    return JsonResponse({"value": value, "log": handler.stream.getvalue().splitlines()})


urlpatterns = [path("<name>", play)]
