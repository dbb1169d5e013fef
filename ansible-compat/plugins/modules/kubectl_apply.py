#!/usr/bin/python
# SPDX-License-Identifier: Apache-2.0
"""`kubectl apply` that knows whether it changes something."""

from __future__ import annotations

DOCUMENTATION = r"""
module: kubectl_apply
short_description: Applies a Kustomize directory or one object with kubectl
version_added: 1.0.0
description:
  - Compares with C(kubectl diff) first, and applies only if there is a difference.
  - Needs C(kubectl) on the host, and nothing else. It talks to the cluster of the current context; C(KUBECONFIG) chooses another.
options:
  kustomize:
    description: A directory with a C(kustomization.yaml).
    type: path
  overlay:
    description: Keys of a C(kustomization.yaml) to overlay on I(kustomize).
    type: dict
    default: {}
  definition:
    description: One object, instead of a directory.
    type: dict
author:
  - The Muster authors
"""

EXAMPLES = r"""
- name: Apply a directory, with one image replaced
  muster.cluster.kubectl_apply:
    kustomize: /srv/manifests/web
    overlay:
      images: [{name: web, newTag: "1.4"}]
"""

RETURN = r"""
diff:
  description: What C(kubectl diff) shows. The whole manifests if their namespace does not exist yet.
  returned: always
  type: dict
"""

import json
import os
import re

from ansible.module_utils.basic import AnsibleModule


def rendered(module, kubectl):
    """The manifests as text."""
    if module.params["definition"]:
        return json.dumps(module.params["definition"])
    # Kustomize takes no absolute paths.
    base = os.path.relpath(os.path.realpath(module.params["kustomize"]), os.path.realpath(module.tmpdir))
    # kubectl before 1.21, as Debian 12 has it, takes directories only under the old name of this field.
    version = module.run_command([kubectl, "version", "--client", "-o", "json"], check_rc=True)[1]
    field = "bases" if re.search(r'"gitVersion": *"v1\.(\d|1\d|20)\.', version) else "resources"
    with open(os.path.join(module.tmpdir, "kustomization.yaml"), "w") as file:
        json.dump(dict(module.params["overlay"], **{field: [base]}), file)
    return module.run_command([kubectl, "kustomize", module.tmpdir], check_rc=True)[1]


def main():
    module = AnsibleModule(
        argument_spec=dict(
            kustomize=dict(type="path"),
            overlay=dict(type="dict", default={}),
            definition=dict(type="dict"),
        ),
        required_one_of=[["kustomize", "definition"]],
        mutually_exclusive=[["kustomize", "definition"]],
        supports_check_mode=True,
    )
    kubectl = module.get_bin_path("kubectl", required=True)
    manifests = rendered(module, kubectl)

    # Another program in place of diff may not tell by its exit code whether it found something.
    own_diff = {"KUBECTL_EXTERNAL_DIFF": ""}
    code, difference, error = module.run_command([kubectl, "diff", "-f", "-"], data=manifests, environ_update=own_diff)
    if code > 1 and re.search(r'\(NotFound\): namespaces ".+" not found', error):
        # `kubectl diff` cannot compare what belongs to a namespace that does not exist yet.
        code, difference = 1, manifests
    if code > 1:
        module.fail_json(msg="%s\nhint: `kubectl get nodes` must work on this host; KUBECONFIG names its file" % error.strip())
    if code == 1 and not module.check_mode:
        module.run_command([kubectl, "apply", "-f", "-"], data=manifests, check_rc=True)
    module.exit_json(changed=code == 1, diff=dict(prepared=difference))


if __name__ == "__main__":
    main()
