// Package requests validates and decodes client requests, and encodes the responses. Invalid requests never reach the
// log.
package requests
