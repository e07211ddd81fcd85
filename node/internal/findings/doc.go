// Package findings tells operators about the damage that a node has found and repaired.
//
// A finding is a record that damage was found, was repaired, or cannot be repaired. The stores and the host report such
// events to a [Reporter]. It counts them, keeps them in a journal, and delivers them to the config group, which turns them
// into events. It also keeps the evidence that a repair would destroy: the records in which replicas have differed, and
// the names of the keys that a recovery has deleted.
//
// The package finds and repairs nothing itself. No data depends on its files, so errors in reading or writing them are
// only logged.
package findings
