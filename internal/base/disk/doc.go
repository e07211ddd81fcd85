// Package disk has what the two stores of a node (logstore and statestore) share below their
// data: they claim a directory, protect it from other users, and handle disks that are full or
// fail.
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
// Take refuses a directory that is already open (ErrInUse), that a newer version of the program
// has written (*FormatError), or that holds something else (ErrForeign). It changes nothing in such
// a directory. Only the owner can read the files; see Private and Protect.
//
// A full disk is not a failure. Space watches how much room is left. Below a reserve the node
// refuses new data, so that the log, flushes, compactions and deletes can continue. If there is no
// room at all, a write waits, as on a slow disk (Space.FS). A node that starts on a full disk
// deletes its Ballast to get some room.
//
// A failed disk is a failure. The stores never retry an fsync: after one has failed, the success of
// the next one says nothing about the bytes. The store stops for good and tells the node through a
// callback; see Stop. The next process may still read these bytes from the page cache. So a store that
// starts does not count anything as durable of which it does not know that it was synced: it writes such
// content again (Renew), and syncs the names that it finds.
package disk
