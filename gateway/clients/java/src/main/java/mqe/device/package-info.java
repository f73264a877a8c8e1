/** Exactly-once messaging over HTTP for devices of mqe-gateway. Start with {@link mqe.device.Device}. */
package mqe.device;
