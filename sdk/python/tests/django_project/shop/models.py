from django.db import models


class Order(models.Model):
    email = models.TextField()


class Signal(models.Model):
    run = models.TextField()
    status = models.TextField()
