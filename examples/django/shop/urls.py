from django.http import JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_POST

from shop.models import Cart
from shop.tasks import remind


@csrf_exempt
@require_POST
def create_cart(request):
    cart = Cart.objects.create(email=request.POST["email"])
    # This takes effect when the request's transaction commits.
    remind.schedule(cart.pk, request.POST.get("delay", "3d"), cart_id=cart.pk)
    return JsonResponse({"id": cart.pk})


@csrf_exempt
@require_POST
def check_out(request, cart_id):
    get_object_or_404(Cart, pk=cart_id).delete()
    remind.cancel(cart_id)
    return JsonResponse({})


urlpatterns = [
    path("carts", create_cart),
    path("carts/<int:cart_id>/checkout", check_out),
]
