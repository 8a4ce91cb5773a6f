import django

from campanile.django import app

if django.VERSION < (6,):
    from django_tasks import task
else:
    from django.tasks import task


@app.task(timeout=60)
def send_receipt(order: int) -> str:
    return f"receipt {order}"


@task(queue_name="mail", takes_context=True)
def greet(context, name, greeting="Hello"):
    return f"{greeting}, {name}, {context.attempt}"
