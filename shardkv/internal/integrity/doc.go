// Package integrity keeps large values whole. Such a value consists of several records: its key, and its pages. A value
// is broken if its key exists and one of its pages does not.
//
//   - [Assess] runs before a recovery deletes unreadable records. It finds the values that would be broken, so that
//     they can be deleted entirely, and it names what is lost.
//   - A [Checker] finds values that are already broken. The recoveries of release 0.5.0 have left such values, and
//     backups have copied them.
//
// A Checker cannot find a broken string, because a string does not store its pages of zeros. So Assess is the only
// chance to notice that loss.
//
// A receipt of ONCE is named like a page, but is a whole value by itself. It stays if its key is deleted, so that its
// command does not run again.
//
// The package only reads views of the state store.
package integrity
