// Package unnamed keeps temporary data in files that have no name. No other process can find such a file, and the kernel
// frees it however its process ends. So a command that is killed leaves no copy of the data, and nothing to clean up.
//
// The package does not encrypt. Like those of any deleted file, the freed blocks may stay readable on the raw disk.
package unnamed
