// A device on Azure's library for Node.js, for check.py. usage: azure_device.js DEVICE

const { readFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Client, Message } = require("azure-iot-device");
const { Mqtt } = require("azure-iot-device-mqtt");

async function main(device) {
  const client = Client.fromConnectionString(`HostName=localhost;DeviceId=${device};x509=true`, Mqtt);
  const read = (file) => readFileSync(file, "utf8");
  await client.setOptions({ ca: read("ca.pem"), cert: read(`${device}.pem`), key: read(`${device}.key`) });
  await client.open();
  // The library discards the messages that arrive meanwhile.
  await sleep(300);

  const message = new Promise((resolve) => client.on("message", resolve));
  const method = new Promise((resolve) => client.onDeviceMethod("setLevel", (...call) => resolve(call)));
  const twin = await client.getTwin();
  console.log(`twin ${twin.properties.desired.limit}`);
  const rate = new Promise((resolve) => twin.on("properties.desired.rate", resolve));

  const { data, properties } = await message;
  console.log(`message ${data} ${properties.getValue("level")}`);
  const [request, response] = await method;
  console.log(`method ${request.methodName} ${request.payload}`);
  await response.send(200);
  console.log(`desired ${await rate}`);
  await client.sendEvent(new Message("done"));
  await client.close();
}

main(process.argv[2]);
