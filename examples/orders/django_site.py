"""The service as a Django project in one module. Each worker is a client of the group."""

from django.core.exceptions import BadRequest
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views import View
from shop import NewOrder, Shop

from mosaik.blocking import Client

ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
MIDDLEWARE = ["mosaik.web.DjangoErrorMiddleware"]
ROOT_URLCONF = __name__
SECRET_KEY = "only for development"

group = Client.from_config(machine=Shop())  # It connects at its first call.


class Orders(View):
    def post(self, request: HttpRequest, customer: str) -> JsonResponse:
        if not (key := request.headers.get("Idempotency-Key")):
            raise BadRequest("the header Idempotency-Key is missing")
        try:
            new = NewOrder.model_validate_json(request.body)
        except ValueError as error:
            raise BadRequest(error) from error
        placed = group.execute(Shop.place(customer, new), idempotency_key=(customer, key))
        return JsonResponse(placed.result.model_dump(), status=201)

    def get(self, request: HttpRequest, customer: str) -> JsonResponse:
        if not (after := request.GET.get("after", "0")).isdecimal():
            raise BadRequest("after must be a number")
        return JsonResponse(group.query(Shop.page(customer, int(after))).model_dump())


def order(request: HttpRequest, number: int) -> JsonResponse:
    return JsonResponse(group.query(Shop.order(number)).model_dump())


urlpatterns = [
    path("customers/<customer>/orders", Orders.as_view()),
    path("orders/<int:number>", order),
]
