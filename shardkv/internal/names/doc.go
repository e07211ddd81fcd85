// Package names caches the names of a replica's keys in their own order, for the ranges that are scanned. The store
// keeps keys by shard, so without this cache a scan must seek in every shard.
//
// # The contract
//
// Within a cached range, the cache has every name that a view has. It may have more, so a reader must look each name up
// in its view. Values, versions, expiry and damage thus still come from the store, and deletes need not tell the cache.
// Any range may be dropped at any time.
//
// Three rules keep the contract:
//
//   - The names that a batch stores enter the cache before the batch is committed.
//   - A [Load] begins before its view is opened, and collects the names that this view may lack.
//   - A range serves only views from the index of its load on, and only up to the last index that the cache was told
//     of. So a view of a snapshot that was just installed gets no names.
//
// A cache that has no range and expects no load ignores batches, so that writes cost nothing more.
//
// # Memory
//
// A [Cache] belongs to one replica, and all caches of a node share a [Budget]. A cached range is a segment, which is the
// unit of eviction. A segment is also dropped if it has not been used for some minutes, if its deleted names have
// caused too many look-ups, or if it has grown too much.
//
// A segment keeps its names in blocks of about 256 bytes. Each name is encoded as:
//
//	bytes shared with the previous name, 0 for the first   uvarint
//	length of the rest                                     uvarint
//	the rest
//
// The package reads no clock and starts no goroutine.
package names
