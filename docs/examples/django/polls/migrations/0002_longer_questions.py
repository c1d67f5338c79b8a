"""Changing a column rebuilds its table. The choices that refer to it are kept."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = (("polls", "0001_initial"),)
    operations = (migrations.AlterField("Question", "text", models.CharField(max_length=200)),)
