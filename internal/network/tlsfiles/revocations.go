package tlsfiles

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"
)

const listBlockType = "X509 CRL"

// revocations is what the revocation lists of a CA file say. It never changes. The zero value revokes nothing.
type revocations struct {
	// issuers maps the serial number of each revoked certificate, in hex, to the CAs that have revoked it.
	issuers map[string][]*x509.Certificate
	// count is the number of revoked certificates. digest identifies them, whatever their order.
	count  int
	digest uint64
	// nextUpdates maps the public key of each CA that has a list to the time at which its newest list is due to be replaced.
	nextUpdates map[string]time.Time
}

// parseRevocations reads the revocation lists of a PEM file. One of the given CAs must have signed each. It fails if any
// list is damaged, because a revoked certificate would otherwise silently stay valid.
func parseRevocations(content []byte, signers []*x509.Certificate) (revocations, error) {
	r := revocations{issuers: make(map[string][]*x509.Certificate), nextUpdates: make(map[string]time.Time)}
	lists := 0
	for rest := content; ; {
		if hasDERPrefix(rest) {
			return r, errors.New("a part of the file is in DER format: convert a revocation list to PEM with openssl crl -inform der")
		}
		var block *pem.Block
		block, rest = pem.Decode(rest)
		if block == nil {
			break
		}
		if block.Type != listBlockType {
			continue
		}
		lists++
		if err := r.addList(block.Bytes, signers); err != nil {
			return r, fmt.Errorf("revocation list %d in the file %w", lists, err)
		}
	}
	if hasMoreLists(content, lists) {
		return r, errors.New("a revocation list in the file is damaged or cut off")
	}
	return r, nil
}

// hasMoreLists reports whether a PEM file has the first or the last lines of more than n revocation lists.
func hasMoreLists(content []byte, n int) bool {
	return bytes.Count(content, []byte("CRL-----")) > 2*n
}

// hasDERPrefix reports whether content begins like a DER sequence of over 127 bytes. No text in UTF-8 begins like that.
func hasDERPrefix(content []byte) bool {
	content = bytes.TrimSpace(content)
	return len(content) > 1 && content[0] == 0x30 && content[1]&0xfc == 0x80
}

// addList adds a list in DER format. Its error is the predicate of a sentence about the list.
func (r *revocations) addList(der []byte, signers []*x509.Certificate) error {
	//lint:ignore SA1019 The replacement refuses lists of version 1, which "openssl ca" writes by default.
	list, err := x509.ParseDERCRL(der)
	if err != nil {
		return errors.New("is damaged")
	}
	i := slices.IndexFunc(signers, func(ca *x509.Certificate) bool {
		return ca.CheckCRLSignature(list) == nil //lint:ignore SA1019 It belongs to ParseDERCRL.
	})
	if i < 0 {
		return fmt.Errorf("is not signed by a CA of the file: add the certificate of its issuer %q, or remove the list", list.TBSCertList.Issuer)
	}
	if err := checkExtensions(list.TBSCertList.Extensions); err != nil {
		return err
	}
	for _, entry := range list.TBSCertList.RevokedCertificates {
		if err := checkExtensions(entry.Extensions); err != nil {
			return err
		}
		r.add(signers[i], entry.SerialNumber.Text(16))
	}
	key := string(signers[i].RawSubjectPublicKeyInfo)
	if next := list.TBSCertList.NextUpdate; next.After(r.nextUpdates[key]) {
		r.nextUpdates[key] = next
	}
	return nil
}

// checkExtensions refuses the extensions that change what an entry means. RFC 5280, section 5.2: those are critical.
func checkExtensions(extensions []pkix.Extension) error {
	// This one only says which certificates the list covers.
	issuingDistributionPoint := asn1.ObjectIdentifier{2, 5, 29, 28}
	for _, e := range extensions {
		if e.Critical && !e.Id.Equal(issuingDistributionPoint) {
			return fmt.Errorf("has the unsupported critical extension %v: use a complete list, and no delta or indirect one", e.Id)
		}
	}
	return nil
}

func (r *revocations) add(issuer *x509.Certificate, serial string) {
	if slices.Contains(r.issuers[serial], issuer) {
		return
	}
	r.issuers[serial] = append(r.issuers[serial], issuer)
	r.count++
	sum := sha256.Sum256(slices.Concat(issuer.RawSubjectPublicKeyInfo, []byte(serial)))
	r.digest += binary.BigEndian.Uint64(sum[:])
}

// check returns an error if any certificate of the verified chains is revoked.
func (r *revocations) check(chains [][]*x509.Certificate) error {
	if r.count == 0 {
		return nil
	}
	for _, c := range slices.Concat(chains...) {
		serial := c.SerialNumber.Text(16)
		for _, issuer := range r.issuers[serial] {
			// A new CA often has the name of the old one, and may use the same serial numbers. Only its key differs.
			if issuer.CheckSignature(c.SignatureAlgorithm, c.RawTBSCertificate, c.Signature) == nil {
				return fmt.Errorf("the certificate %q with the serial number %s is revoked", c.Subject.CommonName, serial)
			}
		}
	}
	return nil
}

// outdatedSince returns the earliest time at which a CA should have replaced its list, if that is before now.
func (r *revocations) outdatedSince(now time.Time) (since time.Time, isOutdated bool) {
	since = now
	for _, next := range r.nextUpdates {
		if next.Before(since) {
			since = next
		}
	}
	return since, since.Before(now)
}

// RefuseRevoked makes a client's configuration refuse the servers that the revocation lists in a CA file name. It is for
// connections to other products, which do not use Files.
func RefuseRevoked(config *tls.Config, caPEM []byte) error {
	var authorities []*x509.Certificate
	if hasMoreLists(caPEM, 0) {
		var err error
		if authorities, err = parseCertificates(caPEM); err != nil {
			return err
		}
	}
	revoked, err := parseRevocations(caPEM, authorities)
	if err != nil {
		return err
	}
	config.VerifyConnection = func(state tls.ConnectionState) error { return revoked.check(state.VerifiedChains) }
	return nil
}
