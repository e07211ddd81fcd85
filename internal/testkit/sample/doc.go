// Package sample makes values for tests in which it matters how well data compresses. The same seed gives the same
// bytes.
package sample
