// Package tlstest creates certificate authorities and certificates for tests, valid and invalid
// ones, and writes them to the files that a process under test reads. Only tests import it.
package tlstest
