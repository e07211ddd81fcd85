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
//
// Clients of different releases share locks, so this format must not change. Nodes use it to shorten the response to a
// scan, to accept renewals and claims on full disks, and to remove expired places before other keys. Mutual exclusion
// depends on none of that.
//
// # The first scan
//
// A caller creates its place, scans the queue, and claims the lock if it is first. The scan needs no read index. No
// place can appear before an existing one, so any state that includes the caller's write has all its remaining
// predecessors. Such a state was also current at some time during the call, so it justifies the failure of a TryLock.
//
// The caller marks this scan with the consistency LEASE, and gives its token in Scan.PlaceBefore. A leader that has
// applied the shard's writes up to that version answers at once. No clock is involved. Any other node treats the
// scan as linearizable.
//
// A stale read would not do, because it passes the locks of transactions. It could miss an expired predecessor while a
// transaction that depends on that place is still undecided. A scan within the write would make every replica step over
// the deleted places of a busy lock while it applies its log.
package lockqueue
