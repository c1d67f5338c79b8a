import datetime
import uuid

from django.test import TestCase, TransactionTestCase

from .models import Choice, Question

# This is already the next year in the site's time zone.
NEW_YEAR = datetime.datetime(2024, 12, 31, 23, 30, tzinfo=datetime.UTC)


class IndexTests(TestCase):
    @classmethod
    def setUpTestData(cls) -> None:
        Question.objects.create(text="Tea or coffee?", published=NEW_YEAR)

    def test_days_are_local(self) -> None:
        self.assertContains(self.client.get("/?day=2025-01-01"), "Tea")
        self.assertNotContains(self.client.get("/?day=2024-12-31"), "Tea")

    def test_patterns_ignore_case(self) -> None:
        self.assertContains(self.client.get("/?match=^tea"), "Tea")
        self.assertNotContains(self.client.get("/?match=^coffee"), "Tea")


class VoteTests(TransactionTestCase):
    def test_a_form_counts_once(self) -> None:
        question = Question.objects.create(text="Tea or coffee?", published=NEW_YEAR)
        choice = Choice.objects.create(question=question, text="Tea")
        form = {"choice": choice.pk, "key": uuid.uuid4()}
        for _ in range(2):
            response = self.client.post(f"/{question.pk}/vote/", form, follow=True)
            self.assertContains(response, "Tea: 1")
