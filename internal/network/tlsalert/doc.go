// Package tlsalert tells a client why a server has refused its certificate.
//
// In TLS 1.3 the server checks that certificate after the client's handshake has finished. It sends an alert and closes
// the connection. If the client writes before it reads, it would learn only of a broken pipe.
package tlsalert
