// Package bundle decides which transactions of a router share one transaction, and when that is sent. The shared
// transaction is a bundle, and the others are its members. The package is pure: it has no clock, and knows no messages.
//
// Each candidate has a class, and only candidates of one class share a bundle. While a bundle of a class is in flight,
// the next one fills. So bundles grow with the load, and no call waits if there is little.
//
// # Reads
//
// Reads of the same groups form a class. So do all reads that use most groups of the cluster, except pipelines.
//
//   - They are bundled only under load, because otherwise the wait costs more than it saves.
//   - A bundle waits for the previous one for at most 20 ms, or a third of the usual duration.
//   - A member waits for keys and groups that only others need. So it leaves if its bundle is unusually slow.
//   - If a bundle serves less than half of its members, the class makes no bundles for a second.
//
// The same rules apply to shared writes, which do not queue on a key. They need the same groups.
//
// # Other writes
//
// A participant locks its keys until the transaction is decided, so transactions on one key run one by one. A key becomes
// hot if several writes in progress use it. Writes form a class if they have the same groups, and the same hot key at a
// participant. So none is in doubt because of a group that it does not need. Other writes are not bundled.
//
//   - If the members have hot keys in several groups, a bundle waits until the previous one has ended, or for a quarter
//     of their time, but at least 125 ms.
//   - Otherwise it waits like a bundle of reads, and is made only while such writes are fast. In a slow queue, the group
//     of the key offers to decide them, which needs no lock at all.
//   - If the hot key is in the lowest group, a member stays until its deadline. Alone, it would wait for the other
//     members too, because they all lock that key first. Otherwise it leaves after half of its time. Such a write joins
//     only if it has 500 ms left.
//   - A read whose keys keep changing finally locks them. From then on these rules apply to it, in a class of such reads.
//
// Bundling all writes would not work: large bundles always collide, and waiting for locks in all groups at once can
// deadlock. The price of bundles is that a call waits for the previous one, and that after a refusal all members go
// alone. If a group loses data, a whole bundle can be partly applied.
package bundle
