// Package textfile reads what people have typed into a file: settings, certificates, keys and passwords.
//
// Windows, macOS and spreadsheets save the same text in different ways: with a byte-order mark, in
// UTF-16, with other line ends, with a blank at the end. [Decode] returns the same text for all of them,
// and an error that names the remedy for what is not text.
//
// A password or a key needs more care, because each byte of the file may already be in use somewhere.
// [NewSecret] returns both what the file has and what was typed.
package textfile
