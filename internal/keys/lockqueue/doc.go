// Package lockqueue defines how the named locks of the Go client are stored.
//
// A lock is a queue of keys with a TTL, all in one shard. Each holder or waiter owns one key, its place in the queue:
//
//	key    name "/lock/" ID                   if the name has a hash tag, such as {a}
//	       name "{" name "}.lock/" ID         otherwise
//	ID     26 random characters of A-Z and 2-7
//	value  ["0"] token in decimal " " the caller's value
//
// The token is the version with which the key was created, so it is greater than the tokens of all earlier places. The
// write that creates the key cannot know that version, so it stores 0, which means "use the key's version". Later
// writes store the actual token.
//
// Only the place with the lowest token may hold the lock. A value has the leading "0" until its owner has seen that it
// is first in the queue, and has claimed the lock. This mark matters only to observers, not for mutual exclusion.
// Clients of release 0.4.0 parse the mark as a leading zero of the token. They never write the mark, so their places
// count as claimed.
//
// Clients of different releases share locks, so this format must not change. Nodes use it to shorten the response to a
// scan, to accept renewals and claims on full disks, and to remove expired places before other keys. Mutual exclusion
// depends on none of that.
package lockqueue
