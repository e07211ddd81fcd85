// Package disk holds the code that the two stores of a node, logstore and statestore,
// share. It locks a directory, protects it from other users, and handles disks that are
// full or fail.
//
// A store claims its directory with a lock and a FORMAT file:
//
//	LOCK      held while the store is open
//	FORMAT    "flotilla <kind> <level>\n", and from level 2 on "(<release>)\n"
//
// The level is the feature level for which the store is prepared; see package protocol. The release
// is the first one that supports it. The format of the files in the directory may only change
// with the level.
//
// ClaimDir refuses a directory that is already open (ErrInUse), that a newer version of the program
// has written (*FormatError), or that holds something else (ErrForeign). It changes nothing in such
// a directory. ReadContents tells a store's own files from those of others, by a list of all names
// that a store creates. Only the owner can read the files; see Private and Protect.
//
// A full disk is not a failure. Space watches the free space. Below a reserve, the node
// refuses new data, so that the log, flushes, compactions and deletes can continue. If
// there is no space at all, a write waits, as on a slow disk (Space.FS). A node that starts
// on a full disk deletes its Ballast to gain some space.
//
// An I/O error is fatal. The stores never retry an fsync, because after a failed one, the
// success of the next says nothing about the data. The store stops permanently and tells
// the node through a callback; see Stop. The next process may still read the unsynced data
// from the page cache. So a starting store treats data as durable only if it knows that the
// data was synced. It writes all other data again (RewriteAndSync), and syncs the directories.
package disk
