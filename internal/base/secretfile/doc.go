// Package secretfile finds the password or key in the content of a file.
//
// The package is frozen. Keys of encrypted backups are derived from its results, and clients know the passwords that it
// returns. So every file must keep its value, however odd its encoding is. That is why this package, unlike textfile,
// guesses encodings. TestReleasedKeys in backup/repository has the results of each release.
//
// The exact bytes of a file, with whatever an editor has added, may already be in use. So [New] returns both those bytes
// and the text that the author typed.
package secretfile
