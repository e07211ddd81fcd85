package main

// revocationMutants returns bugs that let a revoked certificate in, or a client go without TLS.
func revocationMutants() []*mutant {
	const tlsfiles = "internal/network/tlsfiles"
	return []*mutant{
		{
			name:    "tls-admits-revoked-certificate",
			breaks:  "a handshake refuses a revoked certificate",
			changes: in(tlsfiles+"/peers.go", "l.revoked.check(chains)", "l.revoked.check(nil)"),
			killers: by("./"+tlsfiles, "TestRevokedCertificatesAreRefusedAndDisconnected"),
		},
		{
			name:    "tls-keeps-revoked-connections",
			breaks:  "a new revocation list closes open connections",
			changes: in(tlsfiles+"/files.go", "return !previous.equal(s)", "return false"),
			killers: by("./"+tlsfiles, "TestRevokedCertificatesAreRefusedAndDisconnected"),
		},
		{
			name:    "client-ignores-credentials-of-dialer",
			breaks:  "Options.Credentials applies to a GRPCDialer",
			changes: in("client/grpc.go", "dialer.Credentials = c", "dialer.Credentials = nil"),
			killers: by("./client", "TestCredentialsApplyToAGRPCDialer"),
		},
	}
}
