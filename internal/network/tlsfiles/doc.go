// Package tlsfiles provides TLS for both ends of every connection from three PEM files: a
// certificate, its key, and the CAs to trust. It follows the files, so that certificates can be
// replaced without a restart.
//
// # Contract
//
//   - TLS 1.3 only, and no session tickets. So every handshake verifies the certificates, against the
//     files as they are then.
//   - Files come into use only if they are complete and valid: the key belongs to the certificate, the certificate is
//     valid now, signed by a CA of the CA file and not revoked, and it names Options.Host, if that is set. Load refuses other
//     files. If later files are invalid, the previous ones stay in use, and the log says why, once. A certificate
//     also stays in use after it has expired; [Files.Watch] warns of that.
//   - A handshake checks whether the files have changed, but at most once every checkInterval. Only one handshake
//     at a time does it, and others do not wait. The files are read again only if one of them has changed or the
//     last ones were invalid. [Files.Watch] checks them too, so that a mistake shows before a client connects.
//   - The CA file may have revocation lists. Both ends of a handshake refuse a certificate that a list names, or whose
//     intermediate CA it names. An outdated list still applies; [Files.ListWarning] reports it.
//   - If new files revoke the certificate of an established connection, that connection is closed.
//   - [Files.Watch] closes a connection once its CA has left the CA file, or its certificate has expired. Links between
//     nodes outlast an expiry, and outlast their CA until [Files.Test] has shown that new ones can replace them.
//   - If Options.Host is set, a certificate with another common name comes into use only after [Files.Watch] has
//     registered that name.
//   - The caller has to limit the duration of a handshake.
//
// # Who has to show a certificate
//
// With [Files.Credentials], for gRPC, both ends show a certificate that a CA of the CA file has
// signed. The caller also checks that the server's certificate names the host that it has called.
// With [Files.Listener] and [Files.ServerConfig], the argument decides whether clients must show a
// certificate.
//
// # What it refuses
//
// Files that are not regular or are larger than fileBytesMax, files that are not PEM, keys with a
// passphrase, and certificates without the necessary key usage. It also refuses revocation lists that
// are damaged, signed by an unknown CA, or only a delta. Each error is a single line that names the
// flag and the file.
package tlsfiles
