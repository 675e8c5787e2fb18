from horae_sdk.django import tasks
from horae_sdk.tasks import DoNotRetry, current_run
from shop.models import Cart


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
