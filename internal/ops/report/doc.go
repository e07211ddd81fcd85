// Package report puts what a cluster says about itself into words and JSON, for the flotilla command and for the page
// that nodes serve.
package report
