// Package orders is the sender's side of an order: an administrative command to the config group, such as changing a
// user or moving a shard. An order takes effect at most once, and never after a later order on the same subject,
// however often it is resent or delayed.
//
// The config group numbers the orders that it has decided. Each order carries a [Stamp] in a gRPC header:
//
//  1. The sender draws an ID, and sends the order without a number.
//  2. The leader does nothing, and answers [OvertakenError] with the number of the latest order.
//  3. The sender sends the order again with that number. The config group carries it out, unless it has meanwhile
//     decided another order on the subject. Then it answers OvertakenError again.
//
// Only a sender that is still waiting adopts a newer number, so a delayed duplicate is refused. The config group
// stores its response under the order's ID. So if the response is lost, the next attempt gets the stored one.
//
// The sender is the flotilla command, or else the first node that gets the call.
//
// An ID alone would not do: "on" times out, "off" succeeds, and then the first copy of "on" arrives. Sessions order
// only the requests of one client, and deadlines would depend on clocks. The price is one more round trip for each
// order.
package orders
