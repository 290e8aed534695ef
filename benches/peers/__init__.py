"""The comparison of /kv with Consul, NATS KV and Valkey."""
