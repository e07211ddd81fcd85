// Package orders is the sender's side of an order to the config group, such as a change of a user or a move of a
// shard. An order takes effect at most once, and never after an order on the same subject that was given later,
// however often it is sent and however late a copy arrives.
//
// The config group numbers the orders that it has decided. Each order carries a [Stamp] in a gRPC header:
//
//  1. The sender draws an ID, and sends the order without a number.
//  2. The leader does nothing, and answers [Overtaken] with the number of the latest order.
//  3. The sender sends the order again with that number. The config group carries it out, unless it has meanwhile
//     decided another order on the subject. Then it answers Overtaken again.
//
// Only a sender that still waits takes a newer number, so a copy that the network delivers late is refused. If the
// answer is lost, the next attempt gets it from the receipt that the config group keeps under the ID.
//
// The sender is the flotilla command, or else the first node that gets the call. Below feature level 4, and in
// releases up to 0.3.0, the leader ignores the header and carries out the first attempt.
package orders
