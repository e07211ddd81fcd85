// Package privatedir checks and locks directories in a place that all users share, such as /tmp.
//
// A directory is private if it is no symbolic link, belongs to the user of this process, and gives others no rights. On
// systems other than Unix, no directory is.
package privatedir
