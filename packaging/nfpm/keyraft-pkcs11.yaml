name: keyraft-pkcs11
section: libs
description: |-
  PKCS#11 module for the keys of a keyraft group
  keyraft replicates the keys of PKCS#11 tokens across a group of machines. With
  this PKCS#11 module, applications see the group as one slot with one token,
  whichever members are running. The module is registered with p11-kit.
suggests: [p11-kit]
contents:
  - src: libkeyraft_pkcs11.so
    dst: /usr/lib/${MULTIARCH}/pkcs11/
    expand: true
    file_info: { mode: 0o644 }
    packager: deb
  - { src: libkeyraft_pkcs11.so, dst: /usr/lib64/pkcs11/, packager: rpm }
  - { src: packaging/keyraft.module, dst: /usr/share/p11-kit/modules/ }
  - { dst: /usr/share/doc/keyraft-pkcs11, type: dir }
  - { src: FEATURES.md, dst: /usr/share/doc/keyraft-pkcs11/ }
  - { src: debian/*, dst: /usr/share/doc/keyraft-pkcs11/, packager: deb }
  - { src: LICENSE, dst: /usr/share/doc/keyraft-pkcs11/LICENSE, type: license, packager: rpm }
overrides:
  deb:
    depends: ["libc6 (>= ${GLIBC})", "${DEB_LIBGCC}"]
  rpm:
    depends: ["glibc >= ${GLIBC}", "${RPM_LIBGCC}"]
