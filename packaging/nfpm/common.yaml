# build-packages.sh puts this before each of the other files, sets the variables, and collects the sources in a directory.
arch: ${ARCH}
version: ${VERSION}
release: 1
# Debian requires an address. This domain is reserved, and receives no mail.
maintainer: keyraft maintainers <maintainers@keyraft.invalid>
license: Apache-2.0
priority: optional
umask: 0o022
rpm:
  buildhost: localhost
