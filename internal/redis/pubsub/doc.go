// Package pubsub passes messages from publishers to subscribers at all nodes of a cluster, as PUBLISH and
// SUBSCRIBE do at a single Redis server.
//
// Each node has a [Hub], which knows the subscriptions of the node's own clients. A message goes to all
// nodes that the shard map names, over one ordered stream for each pair of nodes. Each node answers how many
// of its clients have got the message.
//
// # Guarantees
//
//   - A subscriber gets a message at most once. Messages that one client publishes on one channel arrive in
//     order.
//   - When Publish reports the result, all nodes that answer have passed the message on. So what is published
//     after that, at any node, arrives later.
//   - All subscribers at one node get messages in the same order. At different nodes, messages of different
//     publishers may arrive in different orders.
//
// # If a node does not answer
//
// The queue to a node is limited in messages and bytes. While the node answers, publishers wait for room.
// If it has not answered for half a second, publishers do not wait for it until it answers again. Messages wait
// for it for a short time, so a node that restarts does not miss what is published once it serves again. All
// others are dropped and counted.
//
// # Control messages
//
// [Hub.Broadcast] runs a function at all nodes. It uses the same streams, so it has the same guarantees.
package pubsub
