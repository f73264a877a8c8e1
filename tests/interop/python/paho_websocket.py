"""A device on Eclipse Paho that prints one message from a WebSocket, and crashes on "poison". Arguments: PORT ID."""

import os
import sys

import paho.mqtt.client as mqtt

port = int(sys.argv[1])
device = sys.argv[2]
client = mqtt.Client(client_id=device, clean_session=False, transport="websockets")


def on_message(_client: mqtt.Client, _data: None, message: mqtt.MQTTMessage) -> None:
    print(message.payload.decode(), flush=True)
    os._exit(1 if message.payload == b"poison" else 0)


client.on_message = on_message
client.connect("127.0.0.1", port)
client.loop_forever()
