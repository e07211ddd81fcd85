// Package sockets bounds and measures the memory that the kernel holds for the TCP connections of a node. Version 2 of
// cgroups charges that memory to the container. Left alone, Linux lets each socket hold megabytes of unread requests
// and of unsent replies.
//
// A [Pool] has a limit, which it divides in two halves:
//
//   - One half is spread evenly over all connections, as their base sizes.
//   - The other half is lent to connections that transfer data quickly. A connection needs a window of its rate times
//     its round-trip time. So if there is not enough for all, each gets a share in proportion to that time, and all
//     can reach the same rate. Loans are taken back only if others need them.
//
// The size of a receive buffer bounds what is unread. In the other direction the pool bounds only what is unsent
// (TCP_NOTSENT_LOWAT), so that the data in flight can fill any link.
//
// One small size for all would limit a link with 100 ms to about 2 MB/s. The system's settings are no remedy either,
// because a container often cannot change them.
//
// A window cannot be taken back once it is announced. If a buffer shrinks below it, the kernel drops data, and the
// sender backs off for as long as the connection has been unread. So the pool first lowers the window, and shrinks the
// buffer when the old window is used up. Such buffers may together keep as much again as the limit. Beyond that they
// keep their loans, and shrink by force only after two idle minutes. Near connections can borrow only half of the
// memory, so that they cannot keep all of it from distant ones.
//
// The limit can also be exceeded by data in flight, by exempt connections, and by thousands of connections whose base
// size is at its minimum. So the pool also measures its sockets, and reports the [Pool.Excess].
//
// Linux before 5.14 cannot enlarge a receive buffer much once its size has been set. There the pool leaves receive
// buffers to the kernel until it measures an excess, and then shrinks the full ones for good. On other systems, a pool
// does nothing.
package sockets
