// Package userfile reads and writes the files of flotilla user list and flotilla user set --file.
//
// The format is that of Redis' ACL LIST and aclfile, with one line for each user:
//
//	user NAME RULE...
//
// It has three extensions. A line that begins with # is a comment, and a word that begins with a quotation mark is a Go
// string literal. The rules max-rate=N and max-connections=N are limits. If a line has nothing else, its user keeps its
// rights.
package userfile
