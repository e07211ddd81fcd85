// Package tracking implements client-side caching for the Redis port. A [Table] records which clients of a node may have
// cached which keys, and sends them invalidations when those keys change. Package resp parses the commands, reports
// reads and changes to the table, and delivers the invalidations through the [Client] interface.
//
// A client may cache a value until it receives an invalidation for the key. Two rules ensure that it receives one:
//
//   - The caller reports a read before it sends it. So every write that the read misses causes an invalidation.
//   - A Client writes an invalidation after the replies to earlier tracked reads. Otherwise the invalidation could
//     overtake a stale value, which the client would then cache forever.
//
// A needless invalidation only costs the client a read. So if changes may have been missed, all tracked keys are
// invalidated. Lettuce fails on a null invalidation, which means "all keys", so the keys are listed whenever possible.
package tracking
