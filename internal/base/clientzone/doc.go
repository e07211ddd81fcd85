// Package clientzone reads the zone of a Go client or a command from the environment.
package clientzone
