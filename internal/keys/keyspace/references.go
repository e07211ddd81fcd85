package keyspace

import "slices"

// Reference names a page that must exist. A page is a part of a large collection, stored in a record of its own. The checks
// for damage follow references to find values that lack a page.
type Reference struct {
	Number uint32
	// Kind is KindPage or KindRawPage.
	Kind Kind
}

// References returns the pages to which the key of a collection, or one of its pages, refers directly. It returns nil
// for other records. That includes a large string, whose pages may all be absent.
func (s *Stored) References() (refs []Reference) {
	isCollection := s.PagesID() != 0 && s.Kind.Plain() != KindString
	hasPagesBelow := s.Kind == KindPage && len(s.Body) > 0 && s.Body[0] != plainLeaf
	if !isCollection && !hasPagesBelow {
		return nil
	}
	k := s.detached()
	if hasPagesBelow {
		return decodeNode(k, 0 /* id */, s.Body).appendReferences(nil)
	}
	for _, t := range k.trees() {
		refs = t.root.appendReferences(refs)
	}
	return refs
}

// HasExpired reports whether a key is absent for readers at the given time, in unix ms. That is also so for a hash
// whose fields have all expired.
func (s *Stored) HasExpired(now int64) bool {
	k := s.detached()
	k.space.now = now
	k.hideIfAllFieldsExpired()
	return !k.exists || (s.Expires != 0 && s.Expires <= now)
}

// state returns the content of a key that was just loaded.
func (s *Stored) state() state {
	return state{exists: s.Version != 0, kind: s.Kind.Plain(), pagesID: s.PagesID(), hasExpiringData: s.Kind&FlagTimed != 0, expires: s.Expires, body: s.Body}
}

// detached returns the record as a key of a space that can load no page.
func (s *Stored) detached() *Key {
	return &Key{space: New(noSource{}, 0 /* now */), isLoaded: true, state: s.state()}
}

// noSource is a Source that never has a key yet.
type noSource struct{}

// Load implements Source.
func (noSource) Load([]byte) (Stored, bool, error) { return Stored{}, false, nil }

// trees returns all trees of a collection that has pages.
func (k *Key) trees() (trees []*tree) {
	var large *largeValue
	switch k.kind {
	case KindHash:
		large = decodeHash(k, k.body).large
	case KindEtcd, KindOwnership:
		large = decodeTables(k, k.body).large
	case KindStream:
		stream := decodeStream(k, k.body)
		large = stream.large
		for _, g := range stream.Groups() {
			trees = append(trees, g.pending)
		}
	default:
		large = decodeLarge(k, k.body)
	}
	return append(trees, large.first, large.second)
}

func (n *node) appendReferences(refs []Reference) []Reference {
	for _, c := range n.children {
		refs = append(refs, Reference{c.number, KindPage})
	}
	for _, e := range n.elements {
		for _, number := range slices.Concat(e.keyParts.pageNumbers(), e.parts.pageNumbers()) {
			refs = append(refs, Reference{number, KindRawPage})
		}
	}
	return refs
}
