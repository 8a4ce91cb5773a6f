import os

from fastapi import FastAPI, HTTPException, Request

from campanile import FencingGuard, SignatureError, StaleTokenError, verify_webhook

app = FastAPI()
secret = os.environ["WEBHOOK_SECRET"]
guard = FencingGuard()


@app.post("/reports")
async def make_report(request: Request) -> dict[str, str]:
    try:
        webhook = verify_webhook(request.headers, await request.body(), secret)
        guard.check(webhook.run_id, webhook.fencing_token)
    except SignatureError as error:
        raise HTTPException(401, str(error)) from error
    except StaleTokenError as error:
        raise HTTPException(409, str(error)) from error
    payload = await request.json()
    return {"report": f"{webhook.id}.{payload['format']}"}
