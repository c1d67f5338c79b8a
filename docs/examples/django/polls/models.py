from django.db import models


class Question(models.Model):
    text = models.CharField(max_length=200)
    published = models.DateTimeField()

    def __str__(self) -> str:
        return self.text


class Choice(models.Model):
    question = models.ForeignKey(Question, on_delete=models.CASCADE, related_name="choices")
    text = models.CharField(max_length=200)
    votes = models.PositiveIntegerField(default=0)

    def __str__(self) -> str:
        return self.text


class Ballot(models.Model):
    """A counted vote. Its key comes from the form, so that a retry cannot count it again."""

    key = models.UUIDField(primary_key=True)
    choice = models.ForeignKey(Choice, on_delete=models.CASCADE)
