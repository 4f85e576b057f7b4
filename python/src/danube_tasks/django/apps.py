from django.apps import AppConfig


class DanubeConfig(AppConfig):
    name = "danube_tasks.django"
    label = "danube"
    verbose_name = "Danube"
