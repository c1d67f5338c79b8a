from django.contrib import admin

from .models import Choice, Question

admin.site.register(Question, date_hierarchy="published", search_fields=["text"])
admin.site.register(Choice, list_display=["text", "question", "votes"])
