//go:build !wrongreads

package multiraft

// wrongReads is false in normal builds. See wrongreads.go for the deliberately broken variant that tests use.
const wrongReads = false
