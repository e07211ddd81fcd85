// Package mounts reads which file systems a Linux machine has mounted, and which it is meant to mount.
//
// It opens no files: callers pass the contents of /proc/self/mountinfo and /etc/fstab, or a function that reads them. It
// skips lines that it cannot parse.
package mounts
