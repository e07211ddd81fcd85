# The Debian package. deploy/release sets the variables.
name: flotilla
version: ${VERSION}
arch: ${ARCH}
platform: linux
section: database
priority: optional
maintainer: Flotilla maintainers <flotilla-kv@users.noreply.github.com>
homepage: https://github.com/flotilla-kv/flotilla
license: Apache-2.0
description: |-
  linearizable, horizontally scalable key-value store
  Flotilla splits the keys into shards and replicates each shard with Raft.
  It adds groups and moves shards as the cluster grows, while it keeps serving.
  Programs use it through its Go client, or through Redis and etcd clients.
depends:
  - adduser
contents:
  - src: ${FILES}/flotilla
    dst: /usr/bin/flotilla
    expand: true
    file_info: {mode: 0755}
  - src: deploy/flotilla.conf
    dst: /etc/flotilla/flotilla.conf
    type: config|noreplace
    file_info: {mode: 0644}
  - src: deploy/debian/needrestart.conf
    dst: /etc/needrestart/conf.d/flotilla.conf
    type: config|noreplace
    file_info: {mode: 0644}
  - src: deploy/flotilla.service
    dst: /usr/lib/systemd/system/flotilla.service
    file_info: {mode: 0644}
  - src: ${FILES}/completion.bash
    dst: /usr/share/bash-completion/completions/flotilla
    expand: true
    file_info: {mode: 0644}
  - src: deploy/debian/copyright
    dst: /usr/share/doc/flotilla/copyright
    file_info: {mode: 0644}
  - src: CHANGELOG.md
    dst: /usr/share/doc/flotilla/CHANGELOG.md
    file_info: {mode: 0644}
scripts:
  postinstall: deploy/debian/postinst
  preremove: deploy/debian/prerm
  postremove: deploy/debian/postrm
