// Package bundle decides which transactions of a router share one transaction, and when that is sent. The shared
// transaction is a bundle, and the others are its members. The package is pure: it has no clock, and knows no messages.
//
// Each candidate has a class, and only candidates of one class share a bundle. While a bundle of a class is in flight,
// the next one fills. So bundles grow with the load, and no call waits if there is little.
//
// # Reads
//
// Reads of the same groups form a class. So do all reads that use most groups of the cluster.
//
//   - They are bundled only under load, because otherwise the wait costs more than it saves.
//   - A bundle waits for the previous one for at most 20 ms, or a third of the usual duration.
//   - A member waits for keys and groups that only others need. So it leaves if its bundle is unusually slow.
//   - If a bundle serves less than half of its members, the class makes no bundles for a second.
package bundle
