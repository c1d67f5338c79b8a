from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.CreateModel(
            "Question",
            [
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("text", models.CharField(max_length=80)),
                ("published", models.DateTimeField()),
            ],
        ),
        migrations.CreateModel(
            "Choice",
            [
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                (
                    "question",
                    models.ForeignKey("polls.Question", models.CASCADE, related_name="choices"),
                ),
                ("text", models.CharField(max_length=200)),
                ("votes", models.PositiveIntegerField(default=0)),
            ],
        ),
        migrations.CreateModel(
            "Ballot",
            [
                ("key", models.UUIDField(primary_key=True, serialize=False)),
                ("choice", models.ForeignKey("polls.Choice", models.CASCADE)),
            ],
        ),
    )
