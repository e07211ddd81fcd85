// Package pubsub passes messages from publishers to subscribers at all nodes of a cluster, as PUBLISH and
// SUBSCRIBE do at a single Redis server.
//
// Each node has a [Hub], which knows the subscriptions of the node's own clients. A message goes to the
// nodes that may have subscribers, over one ordered stream for each pair of nodes. Each node answers how many
// of its clients have got the message.
//
// Subscribers are connections of the Redis port, and calls at the gRPC port: see [Listener].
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
// # Which nodes get a message
//
// The interest of a node is a set of bits, with one for each channel and pattern that has subscribers there. A node
// that publishes asks the others for theirs, and gets a lease with it:
//
//   - For a second from its ask, the publisher leaves out messages that the interest does not want. After that, such
//     messages wait for the answer to another ask. So a node that publishes nothing sends nothing.
//   - A subscription counts only when [Hub.Announce] has returned. That tells new bits to the nodes with a lease, and
//     waits until each has confirmed them or its lease is over. In its first second a process also waits for the
//     leases of its predecessor.
//
// So a message is never left out for a subscription that was confirmed before it, even if a node stands still or a
// link is cut. This relies on monotonic clocks whose rates differ by less than an eighth. Nodes of release 0.3.0 tell no
// interest and get all messages. They ask for none, and send all.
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
//
// [Hub.Script] and [Hub.Cursor] fetch from other nodes what a client has left there before it changed nodes.
package pubsub
