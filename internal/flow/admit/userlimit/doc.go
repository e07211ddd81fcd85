// Package userlimit holds the users of a node to their [Limits], on all ports together.
//
//	limiter.go   the users and their limits
//	seat.go      which connections count, and what happens to the others
//	turns.go     when a command may run
//	passes.go    commands that pass the waiting ones
//	pause.go     how a command avoids its client's timeout (pure)
//	rate.go      a rate that belongs to no user
//	bucket.go    how many commands the rate allows (pure)
//	usage.go     the counts for metrics
//
// # Connections
//
// A connection gets a [Seat] for each user that it authenticates as. If the user has too many connections, the seat is
// in the lobby. Such a connection runs no command. It has [LobbyTime] to read its error, or to log in as another user,
// and is then dismissed. The lobby has a limited size, so refused connections cannot fill the node.
//
// # Rate
//
// All seats of a user share a token bucket. If it is empty, they take turns: the seat that has run the fewest commands
// goes first. The requests of one seat run in order. A request that costs more than the bucket holds runs when the
// bucket is full, and leaves a debt. A request waits for as long as its caller asks. If it gets no turn by then, or if
// the waiting requests take too much memory, it is refused and has had no effect.
//
// Requests wait instead of failing at once, because many libraries hide errors within a pipeline, or never repeat an
// unlock. Nodes do not coordinate, because a node is what a user can overload. The price is that a client gets the rate
// once at each node, and that a script or a large value counts as one command.
//
// A caller must hold neither a reservation of memory nor a processor while it waits; see package admit.
//
// # Cost
//
// The commands of a user without limits take no lock and allocate nothing. All methods may be called concurrently. A
// nil *Seat has no limits.
package userlimit
