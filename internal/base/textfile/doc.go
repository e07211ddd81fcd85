// Package textfile reads the files that people write: settings, plans, users and certificates.
//
// [Decode] accepts UTF-8, and UTF-16 with a byte-order mark. It guesses no encoding: for other files it returns an error
// that says how to save them. Keys and passwords go through package secretfile instead.
package textfile
