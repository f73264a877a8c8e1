"""A device on Azure's library for Python, for check.py. usage: azure_device.py DEVICE"""

import sys
import time
from pathlib import Path
from queue import Queue
from typing import Any

from azure.iot.device import X509, IoTHubDeviceClient, MethodResponse


def main(device: str) -> None:
    client = IoTHubDeviceClient.create_from_x509_certificate(
        X509(f"{device}.pem", f"{device}.key"), "localhost", device, server_verification_cert=Path("ca.pem").read_text()
    )
    received: Queue[str] = Queue()

    def on_message(message: Any) -> None:
        received.put(f"message {message.data.decode()} {message.custom_properties['level']}")

    def on_method(request: Any) -> None:
        client.send_method_response(MethodResponse.create_from_method_request(request, 200))
        received.put(f"method {request.name} {request.payload}")

    client.connect()
    # The library discards the messages that arrive meanwhile.
    time.sleep(0.3)
    client.on_message_received = on_message
    client.on_method_request_received = on_method
    client.on_twin_desired_properties_patch_received = lambda patch: received.put(f"desired {patch['rate']}")
    for _ in range(3):
        print(received.get(), flush=True)
    print(f"twin {client.get_twin()['desired']['limit']}", flush=True)
    client.send_message("done")
    client.shutdown()


if __name__ == "__main__":
    main(sys.argv[1])
