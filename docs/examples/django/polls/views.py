import uuid

import ringlite
from django.db import OperationalError, transaction
from django.http import HttpRequest, HttpResponse, HttpResponseBadRequest
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.http import require_POST

from .models import Ballot, Choice, Question

ATTEMPTS = 5


def index(request: HttpRequest) -> HttpResponse:
    """Lists the questions, optionally of one day (?day=2025-01-31) or by pattern (?match=^Wh)."""
    questions = Question.objects.order_by("-published")
    if day := request.GET.get("day"):
        questions = questions.filter(published__date=day)
    if pattern := request.GET.get("match"):
        questions = questions.filter(text__iregex=pattern)
    return render(request, "polls/index.html", {"questions": questions})


def detail(request: HttpRequest, question_id: int) -> HttpResponse:
    question = get_object_or_404(Question, pk=question_id)
    return render(request, "polls/detail.html", {"question": question, "key": uuid.uuid4()})


@require_POST
def vote(request: HttpRequest, question_id: int) -> HttpResponse:
    try:
        choice_id, key = int(request.POST["choice"]), uuid.UUID(request.POST["key"])
    except KeyError, ValueError:
        return HttpResponseBadRequest("Select a choice.")
    for _ in range(ATTEMPTS):
        try:
            count_vote(question_id, choice_id, key)
            return redirect("detail", question_id)
        except OperationalError as error:
            # An unknown outcome may be retried only because count_vote is idempotent.
            causes = (ringlite.RetryableError, ringlite.OutcomeUnknownError)
            if not isinstance(error.__cause__, causes):
                raise
    return HttpResponse("The database is unavailable. Submit the form again.", status=503)


@transaction.atomic
def count_vote(question_id: int, choice_id: int, key: uuid.UUID) -> None:
    choice = get_object_or_404(Choice, pk=choice_id, question=question_id)
    _, is_new = Ballot.objects.get_or_create(key=key, defaults={"choice": choice})
    if is_new:
        # The transaction holds the write lock, so the count cannot have changed since the read.
        choice.votes += 1
        choice.save()
