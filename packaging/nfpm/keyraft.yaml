name: keyraft
section: admin
description: |-
  Replicates the keys of PKCS#11 tokens: the member and its commands
  keyraft replicates the keys of PKCS#11 tokens (hardware security modules,
  SoftHSM, or a built-in software token) across a group of machines. This
  package contains the member, which runs as a systemd service, and the commands
  that manage a group. 'keyraft setup' creates a group or joins one.
recommends: [keyraft-pkcs11]
contents:
  - { src: keyraft, dst: /usr/bin/keyraft }
  - { src: packaging/keyraft.service, dst: /usr/lib/systemd/system/ }
  - { src: packaging/keyraft-backup.service, dst: /usr/lib/systemd/system/ }
  - { src: packaging/keyraft-backup.timer, dst: /usr/lib/systemd/system/ }
  - { src: packaging/keyraft.sysusers, dst: /usr/lib/sysusers.d/keyraft.conf }
  - { src: packaging/keyraft.tmpfiles, dst: /usr/lib/tmpfiles.d/keyraft.conf }
  - { dst: /usr/share/keyraft, type: dir }
  - { src: packaging/monitoring, dst: /usr/share/keyraft/monitoring, type: tree }
  - { src: manuals/*.1.gz, dst: /usr/share/man/man1/ }
  - { src: manuals/keyraft.bash, dst: /usr/share/bash-completion/completions/keyraft }
  - { src: manuals/keyraft.fish, dst: /usr/share/fish/vendor_completions.d/ }
  - { src: manuals/_keyraft, dst: /usr/share/zsh/vendor-completions/, packager: deb }
  - { src: manuals/_keyraft, dst: /usr/share/zsh/site-functions/, packager: rpm }
  - { src: doc, dst: /usr/share/doc/keyraft, type: tree }
  - { src: debian/*, dst: /usr/share/doc/keyraft/, packager: deb }
  - { src: LICENSE, dst: /usr/share/doc/keyraft/LICENSE, type: license, packager: rpm }
overrides:
  deb:
    depends: ["libc6 (>= ${GLIBC})", "${DEB_LIBGCC}", systemd | systemd-sysusers, systemd | systemd-tmpfiles]
    scripts:
      postinstall: packaging/debian/keyraft/postinst
      preremove: packaging/debian/keyraft/prerm
      postremove: packaging/debian/keyraft/postrm
  rpm:
    depends: ["glibc >= ${GLIBC}", "${RPM_LIBGCC}", systemd, /usr/bin/systemd-sysusers, /bin/sh]
    scripts:
      postinstall: packaging/rpm/post
      preremove: packaging/rpm/preun
      postremove: packaging/rpm/postun
