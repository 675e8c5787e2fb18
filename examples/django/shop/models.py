from django.db import models


class Cart(models.Model):
    email = models.EmailField()
    reminded_at = models.DateTimeField(null=True)
