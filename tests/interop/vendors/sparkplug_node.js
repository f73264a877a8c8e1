// An edge node on Eclipse Tahu's Sparkplug library for Node.js, for check.py. usage: sparkplug_node.js DEVICE

const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const { newClient } = require("sparkplug-client");

const payload = () => ({ timestamp: Date.now(), metrics: [{ name: "on", type: "Boolean", value: false }] });
const describe = ({ metrics: [metric] }) => `${metric.name} ${metric.value}`;

async function main(device) {
  const node = newClient({
    serverUrl: "mqtts://localhost:8883",
    groupId: "plant1",
    edgeNode: device,
    clientId: device,
    // The library requires these, but the certificate identifies the node.
    username: device,
    password: "unused",
    mqttOptions: { ca: readFileSync("ca.pem"), cert: readFileSync(`${device}.pem`), key: readFileSync(`${device}.key`) },
  });
  node.on("birth", () => {
    node.publishNodeBirth(payload());
    node.publishDeviceBirth("press", payload());
  });
  const [[nodeCommand], [target, deviceCommand]] = await Promise.all([once(node, "ncmd"), once(node, "dcmd")]);
  console.log(`ncmd ${describe(nodeCommand)}`);
  console.log(`dcmd ${target} ${describe(deviceCommand)}`);
  node.publishDeviceData(target, payload());
  // Leave without DISCONNECT, so that the death certificate arrives as the will.
  setTimeout(() => process.exit(), 300);
}

main(process.argv[2]);
