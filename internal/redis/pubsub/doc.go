// Package pubsub passes messages from publishers to subscribers at all nodes of a cluster, as PUBLISH and
// SUBSCRIBE do at a single Redis server.
//
// Each node has a [Hub], which knows the subscriptions of the node's own clients. A message goes to the nodes that may
// have subscribers, over one ordered stream for each pair of nodes. Each node responds with the number of its clients
// that received the message.
//
// A subscriber is either a connection to the Redis port, or a streaming call at the gRPC port (see [Listener]).
//
// # Terms
//
//	listener  a subscriber at the gRPC port
//	peer      this node's queue and stream for one other node
//	interest  a bitmap of the channels and patterns that have subscribers at a node
//	lease     a publishing node's copy of another node's interest, on which it may rely for a second
//	grant     the record of such a lease at the node that has given it
//	program   Redis commands that run together: one command, a transaction or a script
//
// # Guarantees
//
//   - A subscriber gets a message at most once. Messages that one client publishes on one channel arrive in
//     order.
//   - When Publish reports its result, all responsive nodes have delivered the message. So a message that is published
//     after that, at any node, arrives later.
//   - All subscribers at one node get messages in the same order. At different nodes, messages of different
//     publishers may arrive in different orders.
//
// # Which nodes get a message
//
// A node's interest is a bitmap that summarizes the channels and patterns with subscribers at that node. A publishing
// node requests the interest of each other node, and receives it with a lease:
//
//   - For one second after its request, the publisher skips messages that do not match the interest. After that, such
//     messages wait until the lease is renewed. A node that publishes nothing renews no leases.
//   - A subscription is in effect once [Hub.Announce] has returned. It sends new bits to the leaseholders, and
//     waits until each has confirmed them or its lease has expired. In the first second after a restart, it also waits
//     for any leases that the previous process granted.
//
// So a message is never skipped for a subscription that was confirmed before it was published, even if a node is paused
// or partitioned. This relies on monotonic clocks whose rates differ by less than an eighth.
//
// # If a node does not respond
//
// The queue to each node is limited in messages and bytes. While the node responds, publishers wait for room in the
// queue. After half a second without a response, the node counts as silent, and publishers stop waiting for it until it
// responds again. Messages for a silent node are kept for a short time, so that a restarted node does not miss those
// published just after it came back. Messages that expire or do not fit are dropped and counted.
//
// A client's next message can then overtake one that is kept, if it passes through another node. That is possible
// because the messages of programs are published by the leaders of their groups. So the receiver drops a late message
// if it has delivered a newer one on that channel from another node, and a leader has published either of them; see
// order.go.
//
// A message can also be late before it is sent. A leader that was cut off or paused learns of a commit after the next
// leader has answered the client's retry. Unless the client confirms that it still waits, the leader marks the message as
// late, with the time at which the commit began. The receiver drops it if it has delivered a newer message on that
// channel, other than a late one of the same leader.
//
// # Control messages
//
// [Hub.Broadcast] runs a function at all nodes. It uses the same streams, so it has the same guarantees as a message.
//
// [Hub.Script] and [Hub.Cursor] fetch a script or a SCAN cursor from other nodes, for a client that has switched nodes.
package pubsub
