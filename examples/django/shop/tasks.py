from django.conf import settings

from horae_sdk.tasks import DoNotRetry, Tasks, current_run
from shop.models import Cart

tasks = Tasks(
    "django-shop",
    url="http://127.0.0.1:8000/horae",
    signing_secret=[settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS],
)


@tasks.cron("0 2 * * *", tz="Europe/Berlin", overlap_policy="skip")
async def nightly_report():
    print(f"{await Cart.objects.acount()} carts are open on {current_run().due_at:%F}")


@tasks.task
def remind(cart_id: int):
    cart = Cart.objects.filter(pk=cart_id).first()
    if cart is None:
        raise DoNotRetry(f"cart {cart_id} no longer exists")
    if cart.reminded_at is None:  # A retry must not send a second reminder.
        print(f"Reminding {cart.email}")
        cart.reminded_at = current_run().due_at
        cart.save()
