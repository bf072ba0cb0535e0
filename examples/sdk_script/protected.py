"""Charge a customer, store the receipt, and hand the order to the warehouse: `python SCRIPT ORDER CUSTOMER`."""

import os
import sys

import boto3
import stripe

import amends

stripe.api_key = os.environ["STRIPE_KEY"]
stripe.api_base = os.environ.get("STRIPE_URL", stripe.api_base)
amends.intercept(contracts=["stripe", "aws"], hosts={"api.stripe.com": stripe.api_base})


@amends.workflow.run("fulfil-{order}")
def fulfil(order: str, customer: str) -> None:
    charge = stripe.Charge.create(customer=customer, amount=1250, currency="eur", description=order)
    s3 = boto3.client("s3")
    s3.put_object(Bucket="receipts", Key=f"{order}.txt", Body=f"Paid with {charge.id}".encode())
    s3.put_object(Bucket="warehouse", Key=f"{order}.txt", Body=b"Ship it")


if __name__ == "__main__":
    fulfil(*sys.argv[1:])
