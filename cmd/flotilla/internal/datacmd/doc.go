// Package datacmd has the commands that read and write keys, such as get, put, del, scan, txn and watch.
package datacmd
