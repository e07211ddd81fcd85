// Package announcer implements the service Leaders, with which clients follow elections and hand-offs. Package
// internal/protocol/leaders has the rules.
//
// A [Server] announces what the node's own replicas know. While a client listens, it also listens to all other nodes
// that have replicas, and passes their announcements on. Without listeners it only keeps the hand-offs that the shard map
// lacks. It reads what replicas have published, so it wakes no idle group.
package announcer
