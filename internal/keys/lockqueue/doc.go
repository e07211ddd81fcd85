// Package lockqueue defines how the named locks of the Go client are stored.
//
// A lock is a queue of keys with a TTL, in one shard. Each holder or waiter has one, its place:
//
//	key    name "/lock/" ID                   if the name has a tag
//	       name "{" name "}.lock/" ID         otherwise
//	ID     26 random characters of A-Z and 2-7
//	value  ["0"] token in decimal " " the caller's value
//
// The token is the version with which the key was created, so it is greater than those of all earlier places. The first
// write cannot know it yet, and has the token 0, which stands for the key's version. Later writes spell it out.
//
// Only the place with the lowest token may hold the lock. A place has the extra "0" until its owner has found that it
// is the first, and has claimed the lock. That matters only to observers, and not for mutual exclusion. Clients of 0.4.0
// read it as a part of the number. They never write it, so their places count as claimed.
//
// Clients of different releases share locks, so this format must stay. Nodes use it only to shorten the answer to a
// scan, and clients do not depend on that.
package lockqueue
