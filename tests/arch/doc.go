// Package arch checks the structure of the code, such as which package may import which. It contains only tests.
package arch
