// Package textfile reads what people have typed into a file: settings, certificates, keys and passwords.
//
// Windows, macOS and spreadsheets save the same text in different ways: with a byte-order mark, in
// UTF-16, with other line endings, with a space at the end. [Decode] returns the same text for all of them.
// For a file that is not text, it returns an error that says how to save the file. Text that must not be refused, such
// as the name of a running node, goes through [ToUTF8].
//
// A password or a key needs more care: its exact bytes, with whatever an editor has added, may already be in use.
// [NewSecret] returns both the exact content of the file and the text that its author typed.
package textfile
