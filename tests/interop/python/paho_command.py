"""A device on Eclipse Paho that prints one command and publishes "done". Arguments: URL ID USER PASSWORD FILTER TOPIC."""

import sys
from urllib.parse import urlsplit

import paho.mqtt.client as mqtt

url = urlsplit(sys.argv[1])
device, user, password, topic_filter, topic = sys.argv[2:]
client = mqtt.Client(client_id=device, transport="websockets" if url.scheme == "ws" else "tcp")


def on_connect(_client: mqtt.Client, _data: None, _flags: dict, code: int) -> None:
    if code != mqtt.CONNACK_ACCEPTED:
        sys.exit(mqtt.connack_string(code))
    client.subscribe(topic_filter, qos=1)


def on_message(_client: mqtt.Client, _data: None, message: mqtt.MQTTMessage) -> None:
    print(message.payload.decode())
    client.publish(topic, "done", qos=1)


client.on_connect = on_connect
client.on_message = on_message
client.on_publish = lambda *_: client.disconnect()
client.username_pw_set(user, password)
client.connect(url.hostname, url.port)
client.loop_forever()
