// Package recopy opens a node's state store, even if it is damaged as a whole: for example in its manifest, or so that it
// lacks entries that the log has already dropped.
//
// The log and the votes of such a node are whole. So it sets the state aside (statestore.SetAside) and starts with
// halted replicas, which vote and store entries. Their leaders then send full copies, as for any other damage.
//
// It does so only if each of the node's groups has a whole voter on another node, which has every entry that this node's
// log has dropped. It asks these nodes themselves, so it needs no leader and no majority. A node whose own state is set
// aside answers that its replicas are damaged, so no two nodes can rely on each other.
//
// # What it refuses
//
// Open changes nothing and returns the damage, with the reason, in these cases:
//
//   - No such voter has answered for some group within WaitMax. Nodes of another cluster do not count.
//   - The log is not prepared for feature level 5, so leaders may be unable to repair replicas.
//   - The log of a replica cannot be loaded, so it is unknown which entries another replica must have.
//   - The state directory is not marked as this node's. It may belong to another node, or be an empty mount point, in
//     which Open leaves an empty store. Every release with feature level 5 writes the mark.
package recopy
